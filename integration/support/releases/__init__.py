"""The harness of ``./test.sh chaos --only releases``: an application, its pipelines, and an independent observer."""
