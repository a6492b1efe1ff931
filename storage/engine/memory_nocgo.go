//go:build !cgo

package engine

// OutsideHeap reports whether caches and memtables are allocated outside Go's heap.
const OutsideHeap = false

// ReturnMemory does nothing: Go's runtime returns freed blocks and memtables by itself.
func ReturnMemory() {}

func mapLargeAllocations() {}
