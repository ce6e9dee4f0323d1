"""Dispatching of a running shop: auctions in its present state decide the operations to start."""

from camac_dra.apps.shop.running_shop.deploy import ShopRequest, deploy_shop
from camac_dra.apps.shop.running_shop.dispatcher import Auction, Dispatcher
from camac_dra.apps.shop.running_shop.state import Operation, read_state

__all__ = ["Auction", "Dispatcher", "Operation", "ShopRequest", "deploy_shop", "read_state"]
