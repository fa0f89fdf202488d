"""The history of a job on a real cluster."""

import pytest

import weir


def test_lists_compares_tags_and_checks_out_runs(volatile_cluster, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    lineage = weir.Lineage(volatile_cluster.client)
    fs = weir.WeirFileSystem(volatile_cluster.endpoint, volatile_cluster.token)

    def train(n):
        command = f'echo {n} >"$WEIR_OUT_0"; echo "score: {n}" >"$WEIR_OUT_1"'
        return lineage.run(command, outputs="/h/model", metrics="/h/m.yaml", name="history")

    first, _ = train(1), train(2)
    runs = lineage.log("/h/model")
    assert [(run.outputs, run.metrics) for run in runs] == [
        ("current", {"score": 2}),
        ("kept", {"score": 1}),
    ]
    assert lineage.diff(first.id).metrics == {"score": (1, 2)}
    assert lineage.diff(first.id).packages == {}
    assert lineage.tag(runs[1], "first").tags == ("first",)
    assert lineage.checkout("first").id == first.id
    assert fs.cat_file("/h/model") == b"1\n"
    lineage.untag("first")
    with pytest.raises(FileNotFoundError):
        lineage.checkout("first")


def test_shows_upstream_parameters_in_a_data_frame(volatile_cluster, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    lineage = weir.Lineage(volatile_cluster.client)
    fs = weir.WeirFileSystem(volatile_cluster.endpoint, volatile_cluster.token)

    @lineage.job
    def fit(model, lr, password, epochs=3):
        model.write_text(str(lr))

    for lr in (0.2, 0.7, 0.4):
        fit.run(weir.Out("/u/model"), lr, password="hunter2")
        command = 'echo "score: $(cat "$WEIR_IN_0")" >"$WEIR_OUT_0"'
        lineage.run(command, inputs="/u/model", outputs="/u/m.yaml", metrics="/u/m.yaml")

    runs = lineage.log("/u/m.yaml", sort="score")
    frame = runs.to_pandas()
    assert list(frame.columns[4:]) == ["score", "lr", "epochs"]
    assert frame["lr"].tolist() == [0.7, 0.4, 0.2]
    assert "<table" in runs._repr_html_()
    assert lineage.log("/u/m.yaml", sort="lr", ascending=True, limit=1) == [runs[2]]
    assert lineage.diff(runs[0]).parameters["params.lr"] == ("0.7", "0.4")
    with pytest.warns(UserWarning) as caught:
        lineage.checkout(runs[2], only=True)
    assert "is not at run" in str(caught[0].message)
    assert lineage.checkout(frame["score"].idxmax()).outputs == "current"
    assert fs.cat_file("/u/model") == b"0.7"
    lineage.tag(runs[0], "top")
    assert [run.kept_for for run in lineage.log("/u/model")] == [(), ("top",), ()]
    lineage.untag("top")
