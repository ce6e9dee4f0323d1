"""The smart grid scenario, in which vehicles at charging stations must be charged before they leave."""
