"""The order book: a job shop with releases, due dates, a choice of machines and set-ups."""
