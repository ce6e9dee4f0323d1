"""The parts of the reader of order tables. `reading` joins them, and `tables.orders` is the entry point."""
