"""Dispatching of a running shop: its state is read, its orders bid, and it is told what to start where."""

from camac_dra.deployment.running_shop.deploy import ShopRequest, deploy_shop
from camac_dra.deployment.running_shop.dispatcher import Auction, Dispatcher
from camac_dra.deployment.running_shop.state import Operation, read_state

__all__ = ["Auction", "Dispatcher", "Operation", "ShopRequest", "deploy_shop", "read_state"]
