"""WordPress and Gitea in a lab, judged by their own clients (integration/README.md#real-applications)."""
