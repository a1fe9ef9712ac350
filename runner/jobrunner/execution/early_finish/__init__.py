"""`ctx.finish`: a handler completes its job in the application's transaction."""
