"""The deployment of the holding policy in front of a real batch scheduler."""
