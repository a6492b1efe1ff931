package backup_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/backup"
)

func TestStoppableProgress(t *testing.T) {
	var got []int64
	progress, stop := backup.StoppableProgress(func(n int64) { got = append(got, n) })
	progress(1)
	stop()
	progress(2)
	require.Equal(t, []int64{1}, got)
}
