"""Records commands and functions as jobs, so that Weir can recompute their outputs."""

from weir.lineage.api import JobFunction, Lineage
from weir.lineage.graph import Graph, Node
from weir.lineage.history import Diff, IoTime, Run, Runs, Upstream
from weir.lineage.options import JobOptions
from weir.lineage.results import Attempt, Failure, Job, JobStatus, Reason, Status, Step
from weir.lineage.script import In, Out

__all__ = [
    "Attempt",
    "Diff",
    "Failure",
    "Graph",
    "In",
    "IoTime",
    "Job",
    "JobFunction",
    "JobOptions",
    "JobStatus",
    "Lineage",
    "Node",
    "Out",
    "Reason",
    "Run",
    "Runs",
    "Status",
    "Step",
    "Upstream",
]
