"""The statements of `jobrunner migrate --plan`. `schema/plan.py` calls these modules in order.

Each proposal is tried in the caller's transaction, so the next one sees its effect. Proposals follow from the structure
of the platform's tables, and never from a list of synonyms.
"""
