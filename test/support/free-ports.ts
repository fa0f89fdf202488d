/** Finds free loopback ports for programs that cannot choose their own. */
export { freePorts } from "../../src/cli/start/ports.ts";
