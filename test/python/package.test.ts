/** Runs the tests of clients/python against the installed package. */
import { withTempDir } from "../support/temp-dir.ts";
import { inVirtualEnvironment, timeoutMs } from "./environment.ts";

describe("The Python package [needs: venv]", function () {
  this.timeout(timeoutMs);

  it("passes its tests on a real cluster [needs: fuse]", () => {
    inVirtualEnvironment("pytest", "-q", "-k", "not TestConformance", "clients/python");
  });

  it("places Dask tasks on the hosts that cache their data [needs: netns]", () =>
    withTempDir(async (directory) => {
      const program = [process.execPath, "--import=tsx", "test/python/two-hosts.ts", directory];
      inVirtualEnvironment("sh", "scripts/in-namespaces.sh", ...program);
    }));
});
