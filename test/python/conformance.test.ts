/** fsspec's conformance tests take long, so they run beside the package's other tests. */
import { inVirtualEnvironment, timeoutMs } from "./environment.ts";

describe("The Python file system [needs: venv] [needs: fuse]", function () {
  this.timeout(timeoutMs);

  it("passes fsspec.tests.abstract", () => {
    inVirtualEnvironment("pytest", "-q", "clients/python/tests/test_fsspec.py");
  });
});
