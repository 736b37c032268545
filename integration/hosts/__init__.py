"""The daemon, the installer, the lab, the benchmarks and the manual."""
