"""Programs that emulate conditions. Each runs in another process, and uses only the standard library."""
