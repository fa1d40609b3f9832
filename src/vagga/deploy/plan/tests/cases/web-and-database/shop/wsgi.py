"""The planner suggests this module for gunicorn."""
