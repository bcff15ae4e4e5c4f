# Longer than the pauses of a busy machine, and shorter than the longest wait that users accept.
brokerdemo config set cluster session.timeout.ms=2000
