"""Exercises that check themselves: the student predicts, something breaks, and the result is judged from outside.

    texts       finds the exercises, reads their texts, and makes the question sheet
    markdown    renders these texts for a terminal or a page
    judge       sets an exercise up, and runs its check
    processes   the referee: runs a student's program in processes, and pauses and kills them
    program     the main function of these processes
    proxy       sits between them and the coordination server; delays and loses requests
    history     what the proxy has seen, for the check's assertions and for the diagram of a failure
    two_leaders an experiment for the lecture: what a leader without its fence loses
    progress    what a student has done so far, and the report about a class

An exercise is a folder below `exercises/`; docs/teaching.md says how to write one.
"""
