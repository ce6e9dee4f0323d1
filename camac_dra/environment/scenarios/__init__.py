"""Application scenarios. Each defines its dynamics, its baseline policies and, if known, its optimal plan."""
