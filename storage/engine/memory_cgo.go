//go:build cgo

package engine

/*
#include <stdlib.h>
#ifdef __GLIBC__
#include <malloc.h>
static void trim(void) { malloc_trim(0); }
#else
static void trim(void) {}
#endif
*/
import "C"

// OutsideHeap reports whether caches and memtables are allocated outside Go's heap.
const OutsideHeap = true

// ReturnMemory releases freed C memory to the operating system. Without this call, glibc holds on to the memory of
// freed blocks and memtables.
func ReturnMemory() { C.trim() }
