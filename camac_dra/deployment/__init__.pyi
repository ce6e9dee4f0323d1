from .agents import deploy_agent as deploy_agent
