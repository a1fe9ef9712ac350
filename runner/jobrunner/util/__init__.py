"""The lowest layer: small internal helpers that import nothing else from this package."""
