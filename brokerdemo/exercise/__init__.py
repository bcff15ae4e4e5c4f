"""Self-checking exercises: the student predicts the effect of a fault, then solves a task that a check tests.

    texts        finds the exercises, parses their texts, and generates the question sheet
    markdown     renders the texts for a terminal or as HTML
    judge        sets up an exercise, runs its check, and returns the verdict
    referee      runs a student's program in several processes, and pauses and kills them
    causes       names the cause of a failure, where the programs' requests show it
    program      the main function of those processes
    two_leaders  an experiment for the lecture: how many records a leader without fencing loses
    progress     a student's progress file, and the report about a class

The processes reach the coordination server through `harness/zookeeper/proxy.py`, which records their requests.
An exercise is a folder below `exercises/`; docs/teaching.md says how to write one.
"""
