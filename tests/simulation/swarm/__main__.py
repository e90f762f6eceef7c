"""Entry point of `python -m tests.simulation.swarm`."""

from tests.simulation.swarm.runner import main

if __name__ == "__main__":
    main()
