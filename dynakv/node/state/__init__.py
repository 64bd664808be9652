"""State shared by the subsystems: context, configuration, metrics, tasks, placement."""
