/** Runs the examples of the Python guide. Those for PyTorch are in the suite `models`. */
import assert from "node:assert/strict";
import { resolve } from "node:path";
import { Reader } from "../ecosystem/manual/reader.ts";
import { packagesDirectory, timeoutMs } from "./environment.ts";

const page = "guides/python.md";

describe("The Python guide [needs: venv] [needs: fuse]", function () {
  this.timeout(timeoutMs);
  let reader: Reader;

  /** Runs a program in the environment that the guide's `pip install` has set up. */
  function python(...parts: string[]): Promise<string> {
    reader.write("example.py", ["import pandas as pd", "import weir", ...parts].join("\n"));
    return reader.run(". ~/env/bin/activate; python example.py");
  }

  before(async () => {
    // With the pinned packages on its path, pip has to install only Weir's.
    reader = new Reader({ PIP_NO_INDEX: "1", PIP_NO_BUILD_ISOLATION: "0" });
    reader.shell.addProgram("pip", "python -m pip");
    await reader.run(`
      mkdir clients; cp -r '${resolve("clients/python")}' clients
      python3 -m venv --without-pip ~/env; . ~/env/bin/activate
      echo '${packagesDirectory()}' >"$(echo ~/env/lib/*/site-packages)/pinned.pth"
      ${reader.code(page, "")}`);
    await reader.start();
  });

  after(() => reader?.close());

  it("writes and reads a table", async () => {
    assert.match(await python(reader.code(page, "(2)")), /^8 +8\n\['\/demo\/a.parquet'\]\n\{/m);
  });

  it("reads with Dask", async () => {
    const output = await python(
      "import distributed, zarr",
      'zarr.create_array("weir://s3/cube.zarr", shape=(2, 2, 2), dtype="i4")[:] = 1',
      'pd.DataFrame({"n": range(3)}).to_parquet("weir://s3/parts/a.parquet")',
      'client = distributed.Client(processes=False, protocol="tcp", host="127.0.0.1", dashboard_address=None)',
      reader.code(page, "Dask"),
      "print(spectrum, [len(each) for each in client.gather(frames)])",
    );
    assert.equal(output, "[4 4] [3]\n");
  });

  it("records jobs", async () => {
    reader.write("mnt/raw/a.csv", "reading\n1\n3\n2\n");
    reader.write(
      "to_zarr.py",
      'import sys, zarr\nzarr.create_array(sys.argv[2], shape=(1,), dtype="i4")\n',
    );
    const output = await python(
      reader.code(page, "Lineage"),
      'print(pd.read_parquet("weir://top.parquet").reading.tolist())',
    );
    assert.match(output, /^\[3, 2, 1\]$/m);
    assert.equal(await reader.run("ls mnt/cube.zarr"), "zarr.json\n");
  });

  it("tests with the fixtures", async () => {
    reader.write(
      "test_report.py",
      `import pandas as pd\n${reader.code(page, "Testing your code")}`,
    );
    assert.match(await reader.run("~/env/bin/python -m pytest -q test_report.py"), /1 passed/);
  });
});
