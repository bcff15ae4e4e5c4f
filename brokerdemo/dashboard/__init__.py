"""The dashboard: a web page that shows a running cluster and replays its faults and restarts in slow motion.

`page_state`, `sample_values`, `headline`, `summaries` and `replay` compute what the page shows, `recording` stores
that and writes HTML reports, `feed` follows a running cluster, and `server` serves it live. The live page and the
reports use the same files in `page/`.
"""
