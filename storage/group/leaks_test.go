package group

import (
	"testing"

	"github.com/pebbledash/pebbledash/pkg/testing/leaks"
)

func TestMain(m *testing.M) { leaks.Main(m) }
