"""The protection of stacks: the loop that keeps it on their services, and what `stack protect` checks and reports."""
