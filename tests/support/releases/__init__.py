"""Install released versions, fill their databases, and compare them with the checkout."""
