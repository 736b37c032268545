"""The twin rule on real hosts: a protected PostgreSQL fares no worse than an unprotected one on the same host."""
