"""Small services that turn orders into invoices, healthy or with one planted bug, for `python -m bench.verdicts`.

Each module takes the name of a variant as its argument. `bench.verdicts.CORPUS` lists the variants.
"""
