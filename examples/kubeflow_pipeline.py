"""A Kubeflow pipeline that fits a calibration line. Its stages pass data through Weir.

Kubeflow passes only URLs, and a stage reads the previous one's output from the cache without
waiting for an upload. This file uses the local runner. On Kubernetes, use an image that has pandas,
pyarrow, kfp and weir, and give the pods WEIR_ENDPOINT and WEIR_TOKEN.
"""

import tempfile

from kfp import dsl, local

stage = dsl.component(base_image="python:3.15", install_kfp_package=False)


@stage
def measure(url: str, samples: int) -> str:
    import numpy as np
    import pandas as pd

    rng = np.random.default_rng(0)
    dose = rng.uniform(0, 10, samples)
    signal = 3 * dose + 5 + rng.normal(0, 0.5, samples)
    signal[::10] = np.nan
    pd.DataFrame({"dose": dose, "signal": signal}).to_csv(url, index=False)
    return url


@stage
def clean(source: str, url: str) -> str:
    import pandas as pd

    pd.read_csv(source).dropna().to_parquet(url)
    return url


@stage
def fit(source: str, url: str) -> float:
    import numpy as np
    import pandas as pd

    table = pd.read_parquet(source)
    slope, offset = np.polyfit(table["dose"], table["signal"], 1)
    pd.Series({"slope": slope, "offset": offset, "samples": len(table)}).to_json(url)
    return float(slope)


@dsl.pipeline
def calibrate(root: str, samples: int = 10_000) -> float:
    raw = measure(url=f"{root}/raw.csv", samples=samples)
    table = clean(source=raw.output, url=f"{root}/clean.parquet")
    return fit(source=table.output, url=f"{root}/model.json").output


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as metadata:
        local.init(runner=local.SubprocessRunner(use_venv=False), pipeline_root=metadata)
        print(f"slope: {calibrate(root='weir://examples/calibration').output:.2f}")
