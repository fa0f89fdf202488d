/** Runs the PyTorch examples of the Python guide, inside the program that they leave out. */
import assert from "node:assert/strict";
import { packagesDirectory } from "../../python/environment.ts";
import { withReader } from "../manual/reader.ts";
import { modelsPython } from "./python.ts";

const page = "guides/python.md";
const program = `
import io, multiprocessing
from pathlib import Path
import numpy, torch.distributed
from PIL import Image

multiprocessing.set_start_method("fork")
torch.distributed.init_process_group("gloo", f"file://{Path.cwd()}/ranks", rank=0, world_size=1)
paths = sorted(str(path) for path in Path.cwd().glob("mnt/images/train/*"))
labels, epoch, transform = range(3), 1, numpy.array

class Folder:
    samples = list(zip(paths, labels))
    def __len__(self):
        return len(paths)
    def __getitem__(self, index):
        return transform(Image.open(paths[index])), labels[index]

images = Folder()
`;
const printLabels = "print(sorted(label for _, batch in loader for label in batch.tolist()))";

describe("The guide to PyTorch [needs: fuse] [needs: torch]", function () {
  this.timeout(1_200_000);

  it("has three loaders that read every image", () =>
    withReader(
      async (reader) => {
        reader.shell.addProgram("python", `'${modelsPython()}'`);
        for (const name of "abc") reader.write(`srv/train/${name}.pgm`, `P5 1 1 255\n${name}`);
        const parts = [
          ...[program, reader.code(page, "Prefetching"), printLabels],
          ...[reader.code(page, "Reading in batches"), printLabels],
          reader.code(page, "Data sets without a walk"),
          "print(sorted(chr(data[-1]) for batch in loader for data in batch))",
        ];
        reader.write("train.py", parts.join("\n"));
        await reader.run('weir fs mount /images "file://$PWD/srv" --immutable');
        const output = await reader.run("python train.py 2>&1");
        assert.match(output, /^\[0, 1, 2\]\n[^]*^\[0, 1, 2\]\n[^]*^\['a', 'b', 'c'\]$/m);
        assert.doesNotMatch(output, /Cannot prefetch/);
      },
      { PYTHONPATH: packagesDirectory(), GLOO_SOCKET_IFNAME: "lo" },
    ));
});
