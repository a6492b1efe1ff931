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

// ReturnMemory returns the pages of freed blocks and memtables to the operating system. glibc keeps
// them otherwise, in an arena for each thread.
func ReturnMemory() { C.trim() }
