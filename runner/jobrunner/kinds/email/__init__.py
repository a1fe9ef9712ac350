"""The kind email_send."""
