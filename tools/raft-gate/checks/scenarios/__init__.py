"""Real programs that use etcd, one in each module. `etcd_programs.py` runs them.

A scenario takes a store, raises an exception if an outcome is wrong, and returns a summary.
"""
