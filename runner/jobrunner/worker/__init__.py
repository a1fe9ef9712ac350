"""The worker: claims jobs, runs their handlers, and tells the database how they ended. README.md is its map."""
