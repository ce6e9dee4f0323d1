from .report import make_plan as make_plan
