/** Keeps the values of keys that take only text, such as `007` or `1e3`, from becoming numbers. */
import { isMap, isScalar, isSeq } from "yaml";
import * as z from "zod";

/** Returns whether the key at `path` takes only text. In a list, any part stands for an item. */
export function isTextKey(schema: unknown, path: readonly string[]): boolean {
  if (
    schema instanceof z.ZodPrefault ||
    schema instanceof z.ZodDefault ||
    schema instanceof z.ZodOptional
  ) {
    return isTextKey(schema.unwrap(), path);
  }
  if (schema instanceof z.ZodPipe) return isTextKey(schema.in, path);
  const [key, ...rest] = path;
  if (key === undefined) return schema instanceof z.ZodString;
  if (schema instanceof z.ZodUnion) return schema.options.some((each) => isTextKey(each, path));
  if (schema instanceof z.ZodArray) return isTextKey(schema.element, rest);
  if (schema instanceof z.ZodRecord) return isTextKey(schema.valueType, rest);
  return schema instanceof z.ZodObject && isTextKey(schema.shape[key], rest);
}

/** Restores the typed text of keys, and of the values of text keys, in the YAML node at `path`. */
export function restoreText(schema: z.ZodType, node: unknown, path: readonly string[]): void {
  if (isSeq(node)) for (const item of node.items) restoreText(schema, item, [...path, "item"]);
  if (isScalar(node) && node.value !== null && isTextKey(schema, path)) node.value = node.source;
  if (!isMap(node)) return;
  for (const { key, value } of node.items) {
    if (!isScalar(key)) continue;
    key.value = key.source;
    restoreText(schema, value, [...path, String(key.value)]);
  }
}
