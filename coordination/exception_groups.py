"""Helpers for the nested exception groups that trio's nurseries raise."""


def leaves(error: BaseException) -> list[BaseException]:
    """Return the exceptions in a possibly nested group, depth first. An exception that is no group is its own leaf."""
    if isinstance(error, BaseExceptionGroup):
        return [leaf for inner in error.exceptions for leaf in leaves(inner)]
    return [error]


def first_leaf(error: BaseException) -> BaseException:
    """Return the first exception in a possibly nested group, or `error` itself if it is no group."""
    return leaves(error)[0]
