"""The wiring of the worker, by subject: each module creates and connects some parts; ``worker.node`` starts them."""
