"""The command ``schedule``, and the part of ``deploy`` that concerns a running shop."""
