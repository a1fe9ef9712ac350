"""Jobs that may have killed their process."""
