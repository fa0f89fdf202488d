export { maxProbeBytes as maxGetBytes } from "../types.ts";
