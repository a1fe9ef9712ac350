"""The process around the jobs: its operating system, how it was started, its log and its event loop."""
