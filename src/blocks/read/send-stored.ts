export { sendParts as sendStored } from "./send-parts.ts";
