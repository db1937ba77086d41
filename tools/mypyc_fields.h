/* An inline cache for reading msgspec struct fields from mypyc-compiled code.

   mypyc calls PyObject_GetAttr for every attribute of a class that it did not compile, which includes all structs.
   That costs 20 ns, about 400 times per task. With this header, each call site remembers the last type and name it saw
   and the field's offset. The name varies in `getattr(row, name)`. Modifying a type changes its version tag, which
   invalidates the cache.

   `./dev wheel` includes the header in every compiled source. It relies on CPython internals and only affects speed, so
   it is not part of the package. See docs/decisions/0014-compiled-core.md. */

#ifndef FFD_FIELDS_H
#define FFD_FIELDS_H

#include <Python.h>

#ifndef Py_GIL_DISABLED /* the cache is protected by the GIL */

typedef struct {
    PyTypeObject *type;
    unsigned int version;
    Py_ssize_t offset;
    PyObject *name; /* a strong reference, so that no other string can get its address */
} FfdField;

/* Do a regular lookup, and cache the offset if the attribute is a plain slot. */
__attribute__((noinline, unused)) static PyObject *ffd_lookup_field(FfdField *cache, PyObject *object, PyObject *name)
{
    PyTypeObject *type = Py_TYPE(object);
    if (type->tp_getattro == PyObject_GenericGetAttr) {
        PyObject *found = _PyType_Lookup(type, name);
        if (found != NULL && Py_IS_TYPE(found, &PyMemberDescr_Type) && type->tp_version_tag != 0) {
            PyMemberDef *member = ((PyMemberDescrObject *)found)->d_member;
            if (member->type == Py_T_OBJECT_EX && member->flags == 0) {
                PyObject *previous = cache->name;
                *cache = (FfdField){type, type->tp_version_tag, member->offset, Py_NewRef(name)};
                Py_XDECREF(previous);
            }
        }
    }
    return PyObject_GetAttr(object, name);
}

__attribute__((unused)) static inline PyObject *ffd_get_field(FfdField *cache, PyObject *object, PyObject *name)
{
    PyTypeObject *type = Py_TYPE(object);
    if (type == cache->type && name == cache->name && type->tp_version_tag == cache->version) {
        PyObject *value = *(PyObject **)((char *)object + cache->offset);
        if (value != NULL) {
            return Py_NewRef(value);
        }
    }
    return ffd_lookup_field(cache, object, name);
}

#define PyObject_GetAttr(object, name) ({ static FfdField cache_; ffd_get_field(&cache_, (object), (name)); })

#endif
#endif
