"""Small programs for `python -m bench.explore`, each with correct variants and variants with one planted bug.

Each module takes the name of a variant as its argument. `bench.explore.CORPUS` lists the variants.
"""
