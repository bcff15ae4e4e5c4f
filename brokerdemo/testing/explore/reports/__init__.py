"""What is printed and stored.

description.py     what is kept of a finished point, with `failure_details.py` and `failure_diagram.py`
report.py          formats the result as text, JSON, JUnit XML and HTML, with `not_tried.py`
saved_progress.py  saves the finished points for `--resume`
"""
