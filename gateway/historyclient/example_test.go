package historyclient_test

import (
	"fmt"
	"time"

	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/gateway/historypb"
)

func ExampleParseMoment() {
	now := time.Date(2026, time.December, 1, 15, 0, 0, 0, time.UTC)
	for _, text := range []string{"10 minutes ago", "14:05", "4711"} {
		moment, err := historyclient.ParseMoment(text, now)
		if err != nil {
			panic(err)
		}
		if rev := moment.GetRevision(); rev > 0 {
			fmt.Println("revision", rev)
		} else {
			fmt.Println(time.UnixMilli(moment.GetTime()).UTC().Format(time.DateTime))
		}
	}
	// Output:
	// 2026-12-01 14:50:00
	// 2026-12-01 14:05:00
	// revision 4711
}

func ExampleDescriber() {
	var describer historyclient.Describer
	for i, color := range []string{"red", "blue"} {
		// A real program receives the versions from the History service.
		record := describer.Describe(&historypb.Version{
			Key:      []byte("/registry/configmaps/shop/theme"),
			Value:    fmt.Appendf(nil, `{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"theme"},"data":{"color":%q}}`, color),
			Revision: int64(10 + i), CreateRevision: 10, Version: int64(1 + i),
		})
		fmt.Println(record.Revision, record.Summary())
	}
	// Output:
	// 10 created
	// 11 data.color: red → blue
}
