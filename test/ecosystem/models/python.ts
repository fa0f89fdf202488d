import { join } from "node:path";
import { runScript } from "../guide-shell.ts";

/** Returns the path of a Python with PyTorch and transformers, which it installs on first use. */
export function modelsPython(): string {
  const requirements = join(import.meta.dirname, "requirements.txt");
  const install = ["models", requirements, "--no-compile", "--only-binary=:all:"];
  return process.env["WEIR_TEST_TORCH_PYTHON"] ?? `${runScript("venv.sh", ...install)}/bin/python`;
}
