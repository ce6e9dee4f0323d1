"""The objective, rewards, credit assignment and episode metrics."""
