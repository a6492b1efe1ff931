package gateway

import (
	"hash/maphash"

	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/gateway/internal/service"
)

// serviceBase holds the dependencies of the services in this package. Its fields do not change after [New].
type serviceBase struct {
	service.Base
	cfg      Config
	store    Store
	memory   *memory.Budget
	refusals *refusalLog
	// flowSeed seeds the hashes of flows.
	flowSeed maphash.Seed
}
