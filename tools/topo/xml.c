/* SPDX-License-Identifier: Apache-2.0
 * Parses captures with Expat, which is loaded at run time. The declarations follow the ABI of
 * libexpat.so.1, so building needs no expat.h. hwloc's importer would not do: it rejects the
 * captures that are written from /sys, and 2.9 crashes on missing attributes. */
#include "topo.h"

#include "os/library.h"

#include <string.h>

enum { MAX_ELEMENTS = 16 * MOST };
enum { XML_ERROR_UNKNOWN_ENCODING = 18, XML_ERROR_INCORRECT_ENCODING = 19 };

typedef struct expat_parser expat_parser;
typedef void expat_start(void *data, const char *name, const char **attributes);
typedef void expat_end(void *data, const char *name);

#define FUNCTIONS(F)                                                                               \
    F(expat_parser *, XML_ParserCreate, const char *encoding)                                      \
    F(void, XML_ParserFree, expat_parser *)                                                        \
    F(void, XML_SetUserData, expat_parser *, void *)                                               \
    F(void, XML_SetElementHandler, expat_parser *, expat_start *, expat_end *)                     \
    F(int, XML_Parse, expat_parser *, const char *text, int bytes, int is_final)                   \
    F(int, XML_StopParser, expat_parser *, unsigned char is_resumable)                             \
    F(int, XML_GetErrorCode, expat_parser *)                                                       \
    F(const char *, XML_ErrorString, int code)                                                     \
    F(unsigned long, XML_GetCurrentLineNumber, expat_parser *)
#define DECLARE(result, name, ...) static result (*name)(__VA_ARGS__);
FUNCTIONS(DECLARE)

bool xml_load(void)
{
#define ROW(result, name, ...) {&(name), #name, false},
    static const hki_function functions[] = {FUNCTIONS(ROW)};
    return !hki_library_load("libexpat.so.1", functions, HKI_COUNT(functions));
}

typedef struct xml_reader {
    expat_parser *parser;
    capture_element *object; /* the innermost open one, or the document */
    int depth, elements;
    const char *problem;
} xml_reader;

static void start_element(void *data, const char *name, const char **attributes)
{
    xml_reader *r = data;
    const bool is_object = !strcmp(name, "object"), is_info = !strcmp(name, "info");
    if (!r->depth && !is_object && strcmp(name, "topology") != 0)
        r->problem = "it is XML, but has no <topology> of hwloc";
    if (++r->depth == DEPTH) r->problem = "its elements are nested more than 63 deep";
    if ((is_object || is_info) && ++r->elements > MAX_ELEMENTS)
        r->problem = "it has more than 131072 <object> and <info> elements";
    if (r->problem) XML_StopParser(r->parser, false);
    if (r->problem || !(is_object || is_info)) return;
    capture_element *element = capture_add(r->object);
    element->is_info = is_info;
    for (; *attributes; attributes += 2)
        capture_set(element, attributes[0], "%s", attributes[1]);
    if (is_object) r->object = element;
}

static void end_element(void *data, const char *name)
{
    xml_reader *r = data;
    r->depth--;
    if (!r->problem && !strcmp(name, "object")) r->object = r->object->parent;
}

static bool has_object(const capture_element *document)
{
    const capture_element *element = document->child;
    while (element && element->is_info)
        element = element->next;
    return element != NULL;
}

static capture_element *parse(const char *text, size_t bytes, bool is_whole, char *error)
{
    if (!xml_load()) {
        snprintf(error, HK_TOOL_TEXT,
                 "reading a capture needs Expat (libexpat.so.1): install it (Debian: libexpat1)");
        return NULL;
    }
    capture_element *document = capture_add(NULL);
    xml_reader r = {.parser = XML_ParserCreate(NULL), .object = document};
    if (!r.parser) tool_fail(TOOL_COMMUNICATOR, "out of memory");
    XML_SetUserData(r.parser, &r);
    XML_SetElementHandler(r.parser, start_element, end_element);
    const bool starts_well = XML_Parse(r.parser, text, (int)bytes, false);
    const bool is_xml = starts_well && (!is_whole || XML_Parse(r.parser, "", 0, true));
    const int code = XML_GetErrorCode(r.parser);
    if (code == XML_ERROR_UNKNOWN_ENCODING || code == XML_ERROR_INCORRECT_ENCODING)
        r.problem = "it declares an unknown or wrong encoding: save it as UTF-8, with "
                    "encoding=\"UTF-8\" in line 1";
    if (starts_well && !is_xml && r.depth) r.problem = "it is cut off: copy the whole file";
    if (is_xml && !has_object(document)) r.problem = "it has no <object>";
    if (!bytes) r.problem = "it is empty";
    if (r.problem)
        snprintf(error, HK_TOOL_TEXT, "%s", r.problem);
    else if (!is_xml)
        snprintf(error, HK_TOOL_TEXT, "line %lu is not valid XML: %s",
                 XML_GetCurrentLineNumber(r.parser), XML_ErrorString(code));
    XML_ParserFree(r.parser);
    if (is_xml && !r.problem) return document;
    capture_free(document);
    return NULL;
}

capture_element *xml_parse(const char *text, size_t bytes, char error[HK_TOOL_TEXT])
{
    return parse(text, bytes, true, error);
}

int xml_may_start(const char *text, size_t bytes, char error[HK_TOOL_TEXT])
{
    capture_element *document = parse(text, bytes, false, error);
    const bool is_valid = document != NULL;
    capture_free(document);
    return is_valid;
}
