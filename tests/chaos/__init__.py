"""Kills, freezes and cuts off what can die."""
