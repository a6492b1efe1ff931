//go:build cgo

package engine

/*
#include <stdlib.h>
#ifdef __GLIBC__
#include <malloc.h>
static void trim(void) { malloc_trim(0); }
static void mapLarge(void) {
	mallopt(M_MMAP_THRESHOLD, 4 << 20);
	mallopt(M_TRIM_THRESHOLD, 8 << 20);
}
#else
static void mapLarge(void) {}
static void trim(void) {}
#endif
*/
import "C"

// OutsideHeap reports whether caches and memtables are allocated outside Go's heap.
const OutsideHeap = true

// ReturnMemory releases freed C memory to the operating system. Without this call, glibc holds on to the memory of
// freed blocks and memtables.
func ReturnMemory() { C.trim() }

// mapLargeAllocations gives each memtable a mapping of its own, which takes memory only where it is written, and none once it
// is freed. By default, glibc stops doing so for all sizes up to that of the largest mapping that was freed.
func mapLargeAllocations() { C.mapLarge() }
