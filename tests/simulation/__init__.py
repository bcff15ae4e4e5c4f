"""A deterministic simulation of a whole cluster in one process: real brokers and coordination servers, and
simulated time, network, disks and faults.

    make simulate SEEDS=1-200
    python -m tests.simulation 17 --verbose
    python -m tests.simulation 1-600 --only servers
    python -m tests.simulation 1-2000 --only recipes

A seed decides every parameter, fault, delay and scheduling decision, so a history replays exactly. `history.py` is the
place to start reading.

    system/                  what the operating system provides: clock, processes, threads, TCP and disks
    cluster.py               starts `Broker.run`, unchanged, in simulated processes
    ensemble/                runs the coordination servers, and has the histories without brokers
    recipes/                 the histories of the recipes and of service discovery
    coordination_server.py   chooses the servers for a history with brokers
    director.py              the process that runs a history
    parameters.py            the sizes, limits and timeouts of a seed
    clients/                 producers, group members and a transactional service
    faults.py, operations.py what goes wrong, and what an operator does meanwhile
    unclean_election.py      the operation that gives up records on purpose, in a tenth of the seeds
    deepening_outage.py      the brokers go down one by one, in the quarter of the seeds that is like Kafka
    degradation.py           the phase in which one fault lasts, in a quarter of the seeds
    rare_cases.py            situations that are provoked at the end, in a fifth of the seeds
    impairments.py           the faults that brokers and servers share
    burst.py, moments.py     which of them a seed chooses, and the moments at which it aims them
    stored_state.py          the committed znodes, against which the brokers are checked
    checks/                  the invariants of every step, and the checks at the end
    situations.py            counts the rare situations that a history reaches
    breakages.py             bugs that the simulation must find, as a test of the simulation itself

Not simulated: the supervisor, TLS, read-only mode and request faults. A process is paused or killed between two turns
of its event loop, or between two file operations. Only the disks of the coordination servers, and a broker's slow disk
in `degradation.py`, take time.
"""
