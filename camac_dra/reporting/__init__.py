"""Progress displays, HTML reports, plots and statistics."""
