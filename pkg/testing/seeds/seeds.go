package seeds

import (
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
)

const seedEnvVar = "PEBBLEDASH_SEED"

// First returns the first seed of a test. A test that needs several seeds counts up from it.
func First() uint64 {
	switch text := os.Getenv(seedEnvVar); text {
	case "":
		return 1
	case "new":
		return 1 + rand.Uint64N(1<<32)
	default:
		n, err := strconv.ParseUint(text, 10, 64)
		if err != nil {
			panic(fmt.Sprintf("%s must be a number or \"new\", not %q", seedEnvVar, text))
		}
		return n
	}
}
