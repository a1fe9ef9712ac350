"""Django in a process that runs jobs. None of it needs the app `jobrunner.django`."""
