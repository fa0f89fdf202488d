import assert from "node:assert/strict";
import * as fc from "fast-check";
import { formatXml, parseXml } from "../../../src/gateway/s3/xml.ts";

const parse = (text: string) => parseXml(Buffer.from(text), ["Key"]);

describe("S3 XML", () => {
  it("preserves every key, so that a batch deletes the right objects", async () => {
    const unit = fc.constantFrom(..." \r\n\t<>&\"'01é".split(""), "😀", "&amp;", "&#65;", "]]>");
    await fc.assert(
      fc.property(fc.array(fc.string({ unit }), { minLength: 1 }), (Key) => {
        assert.deepEqual(parse(formatXml({ Delete: { Key } })), { Delete: { Key } });
      }),
    );
  });

  it("decodes character references, except in CDATA", () => {
    assert.deepEqual(parse("<a>&#x41;<![CDATA[&amp;<!b>]]></a>"), { a: "A&amp;<!b>" });
  });

  it("ignores the declaration, attributes and comments", () => {
    const text = `<?xml version="1.0"?>\n<a xmlns="b">x<!-- it's no <![CDATA[ -->y</a>\n`;
    assert.deepEqual(parse(text), { a: "xy" });
  });

  it("refuses markup that is expensive to parse", () => {
    const attributes = Array.from({ length: 100 }, (_, index) => ` b${index}=">"`).join("");
    const cdata = `<![CDATA[${'"'.repeat(700_000)}]]>`;
    const many = "<b/>".repeat(200_000);
    for (const inner of [`<${"b".repeat(300)}/>`, `<b${attributes}/>`, many, cdata]) {
      assert.throws(() => parse(`<a>${inner}</a>`), { code: "MalformedXML" });
    }
  });

  it("refuses entities and malformed documents", () => {
    const external = '<!DOCTYPE a [<!ENTITY e SYSTEM "file:///etc/passwd">]><a>&e;</a>';
    const deep = "<a>".repeat(1000) + "</a>".repeat(1000);
    for (const text of [external, deep, "<a>&e;</a>", "<a>&#xD800;</a>", "<a><b></a>", "text"]) {
      assert.throws(() => parse(text), { code: "MalformedXML" });
    }
  });
});
