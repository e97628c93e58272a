/* SPDX-License-Identifier: Apache-2.0
 * Finds a codec by its name. */
#include "codec/codec.h"

#include "base/value.h"

const hki_codec *hki_codec_find(const char *name)
{
    for (const hki_codec *const *c = hki_codecs; *c; c++)
        if (hki_name_is(name, (*c)->name)) return *c;
    return NULL;
}

const char *hki_codec_name(uint8_t number)
{
    for (const hki_codec *const *c = hki_codecs; *c; c++)
        if ((*c)->number == number) return (*c)->name;
    return "?";
}

bool hki_wire_parse(const char *text, hki_wire *wire)
{
    *wire = (hki_wire){0};
    if (!text || hki_name_is(text, "off")) return true;
    wire->codec = hki_codec_find(text);
    wire->automatic = !wire->codec && hki_name_is(text, "auto");
    return wire->codec || wire->automatic || hki_is_off(text);
}

const char *hki_wire_name(const char *text)
{
    hki_wire wire;
    if (!text || !hki_wire_parse(text, &wire)) return NULL;
    return wire.codec ? wire.codec->name : wire.automatic ? "auto" : "off";
}
