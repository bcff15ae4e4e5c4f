"""Tickets, which stand in for the dashboard's token in the link that is passed to a browser.

Every user of a machine can read the arguments of a process, and a browser keeps its arguments for as long as it runs.
So the page exchanges its ticket for the token, which works only once. A ticket is a time that is signed with the token,
so that any process which can read the token can issue one.
"""

import hmac

VALID_FOR_NS = 120 * 10**9
"""The time that a browser has to start."""


def issue(token: str, now_ns: int) -> str:
    return f"{now_ns}.{hmac.new(token.encode(), b'%d' % now_ns, 'sha256').hexdigest()}"


class Tickets:
    """The tickets of one run of the server. It refuses earlier ones, because it cannot know whether they were used."""

    def __init__(self, token: str, started_ns: int) -> None:
        self._token = token
        self._started_ns = started_ns
        self._used: set[str] = set()

    def redeem(self, ticket: str, now_ns: int) -> bool:
        """Return True if a ticket is genuine, recent and unused. It then counts as used."""
        try:
            issued_ns = int(ticket.partition(".")[0])
        except ValueError:
            return False
        is_genuine = hmac.compare_digest(ticket.encode(), issue(self._token, issued_ns).encode())
        is_recent = issued_ns >= max(self._started_ns, now_ns - VALID_FOR_NS)
        if not is_genuine or not is_recent or ticket in self._used:
            return False
        self._used.add(ticket)
        return True
