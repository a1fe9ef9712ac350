"""Swarm testing: each seed switches on a random subset of the features, and general oracles judge the run.

A seed passes through the modules in this order:

    chapter.py   reads the command line, and plays and judges each seed
    features.py  lists what a seed can switch on
    plan.py      draws the kinds, the jobs with their programs, and the events
    cluster.py   starts a server and runners
    app.py       declares the plan's kinds, which runners load through handlers.py
    program.py   runs a job's program, in its handler
    driver.py    carries out each event (event.py, actions.py, faults.py), and waits until every job has ended
    history.py   collects what the database, the handlers and the driver have recorded
    oracles/     checks the manual's promises against that history
"""
