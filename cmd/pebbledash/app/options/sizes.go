package options

import (
	"fmt"
	"strconv"
	"strings"
	"unicode"

	"github.com/spf13/pflag"

	"github.com/pebbledash/pebbledash/pkg/bytesize"
)

// sizeValue lets a numeric flag take sizes with units, also in a list such as events=2Gi,pods=4Gi.
type sizeValue struct {
	pflag.Value
	// unitBytes is the unit of a plain number.
	unitBytes int64
}

// acceptUnits lets the numeric flags whose names end in -bytes or -mib take sizes such as 2Gi.
func acceptUnits(flag *pflag.Flag) {
	switch {
	case flag.Value.Type() == "string": // The flag has its own parser.
	case strings.HasSuffix(flag.Name, "-bytes"):
		flag.Value = &sizeValue{flag.Value, 1}
	case strings.HasSuffix(flag.Name, "-mib"):
		flag.Value = &sizeValue{flag.Value, 1 << 20}
	}
}

// Set implements pflag.Value.
func (v *sizeValue) Set(text string) error {
	items := strings.Split(text, ",")
	for i, item := range items {
		start := strings.Index(item, "=") + 1
		size := item[start:]
		if _, err := strconv.ParseInt(size, 0, 64); err == nil || !strings.ContainsFunc(size, unicode.IsLetter) {
			continue
		}
		n, err := bytesize.Parse(size)
		if err != nil {
			return err
		}
		if n > 0 && n < v.unitBytes {
			return fmt.Errorf("%q is less than %s", size, bytesize.Binary(v.unitBytes))
		}
		items[i] = item[:start] + strconv.FormatInt(n/v.unitBytes, 10)
	}
	return v.Value.Set(strings.Join(items, ","))
}
