"""The code for each framework that an application may use, and for external programs.

Importing one of these modules does not import its framework. `attach` connects them with a process that runs jobs, and
`jobrunner.client.frameworks` with a producer.
"""
