"""Results of comparisons on the allocation problem, including savings and schedules."""
