"""A service that keeps the products of each customer in step with their store at a provider."""
