"""Tests `weir.restore` on the root mount, which has no versions."""

from datetime import datetime, timedelta

import pytest

import weir


@pytest.mark.parametrize("as_of", [timedelta(hours=2), datetime(2026, 3, 1).astimezone()])
def test_says_what_a_restore_needs(weir_fs, weir_path, as_of):
    path, to = f"{weir_path}/gone", f"{weir_path}/copy"
    with pytest.raises(weir.WeirError, match="S3 bucket with versioning"):
        weir.restore(path, as_of, to=to, dry_run=True, client=weir_fs.client)


def test_refuses_a_time_that_it_would_have_to_guess():
    with pytest.raises(TypeError, match="datetime or a timedelta"):
        weir.restore("/gone", "03/01/2026")
