"""The learners that keep training deployed agents."""
