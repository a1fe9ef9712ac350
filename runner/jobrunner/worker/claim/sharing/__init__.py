"""How kinds share the workers: in turns, with a reserve, or by giving way."""
