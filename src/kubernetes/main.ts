/**
 * Runs one of the components that the Helm chart starts: `node … main.js COMPONENT [OPTIONS]`. It
 * is a separate program, so that other commands do not load the Kubernetes client or gRPC.
 */
import { WeirError } from "../lib/errors.ts";
import { die, endOnBugs } from "../lib/os/process.ts";

/** A component parses its own options. The process ends when it has nothing left to wait for. */
type Component = () => Promise<{ run(args: string[]): Promise<void> }>;

const components: Readonly<Record<string, Component>> = {
  credentials: () => import("./credentials/run.ts"),
  init: () => import("./init.ts"),
  zone: () => import("./zone.ts"),
  csi: () => import("./csi/driver.ts"),
  operator: () => import("./operator/run.ts"),
};

const [name = "", ...args] = process.argv.slice(2);
const operation = `Cannot run "weir kubernetes ${name}"`;
const dieAsComponent = (thrown: unknown) => die(thrown, operation);

async function main(): Promise<void> {
  if (!Object.hasOwn(components, name)) {
    const expected = Object.keys(components).join(", ");
    throw new WeirError("InvalidArgument", `${operation}: expected one of ${expected}`);
  }
  await (await components[name]!()).run(args);
}

// The Kubernetes client uses deprecated Node APIs, about which a user can do nothing.
Reflect.set(process, "noDeprecation", true);
endOnBugs(dieAsComponent);
main().catch(dieAsComponent);
