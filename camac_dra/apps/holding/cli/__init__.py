"""The parts of ``plan``, ``deploy`` and ``clean`` that concern held jobs."""
