"""The client and the server of the supervisor's control socket, a unix socket that carries JSON lines."""
