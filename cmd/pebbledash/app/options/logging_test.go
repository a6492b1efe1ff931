package options

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestHugeRotationLimits checks that huge limits stay huge when lumberjack converts them to bytes and nanoseconds.
func TestHugeRotationLimits(t *testing.T) {
	c, errs := parse([]string{
		"--enable-log-rotation", "--log-outputs=log",
		`--log-rotation-config-json={"maxage": 999999, "maxsize": 9223372036854775807}`,
	}, nil)
	if errs != nil {
		t.Fatal(errs)
	}
	const day = 24 * time.Hour
	if age := time.Duration(c.Log.Rotation.MaxDays) * day; age < 100*365*day {
		t.Errorf("old logs are deleted after %v", age)
	}
	if size := int64(c.Log.Rotation.MaxMegabytes) << 20; size < 1<<50 {
		t.Errorf("the log is limited to %d bytes", size)
	}
}

func TestLogPath(t *testing.T) {
	for output, want := range map[string]string{
		"file:///var/log/a%20b.log": "/var/log/a b.log", "FILE://localhost/a": "/a", "file:/a": "/a",
		"a%20b.log": "a%20b.log", "log:1": "log:1", "/var/a://b": "/var/a://b", "stderr": "stderr",
		"file://var/log/a": "", "file:///a?b": "", "file:///a#b": "", "file://user@/a": "", "file://": "", "syslog://localhost/a": "",
	} {
		path, err := logPath(output)
		require.Equal(t, want, path, output)
		require.Equal(t, want == "", err != nil, output)
	}
}
