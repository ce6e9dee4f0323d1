"""The reader of demand tables. `read_demand` finds the columns' roles, repairs rows and chooses steps."""
