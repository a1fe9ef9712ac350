"""Optional integrations: Django, OpenTelemetry and external programs."""
