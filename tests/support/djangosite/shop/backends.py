import os
from importlib import import_module

from jobrunner.django import Backend

Task = import_module(os.environ["SITE_TASKS"] + ".base").Task


class InSchema(Task):
    """Takes an argument that its function does not have."""

    def call(self, *args, schema, **kwargs):
        return [schema, super().call(*args, **kwargs)]


class AlsoAsync(InSchema):
    async def acall(self, *args, schema, **kwargs):
        return [schema.upper(), await super().acall(*args, **kwargs)]


class Custom(Backend):
    task_class = InSchema
