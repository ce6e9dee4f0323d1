"""Training in which every worker samples and learns, as in DD-PPO (Wijmans et al. 2020)."""
