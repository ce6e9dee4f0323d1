"""Forecasts of prices and arrivals, and the bids that follow from them."""
