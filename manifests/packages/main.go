package main

import (
	"flag"
	"log"
	"strings"
)

func main() {
	log.SetFlags(0)
	r := &release{}
	archs := flag.String("archs", "amd64,arm64", "architectures, comma-separated")
	flag.StringVar(&r.root, "root", "../..", "the checkout")
	flag.StringVar(&r.out, "out", "../../dist", "output directory, which must not exist before a build")
	flag.StringVar(&r.version, "version", "", "version of the program, such as v1.2.3")
	flag.StringVar(&r.ldflags, "ldflags", "", "flags for the linker")
	action := r.make
	flag.Func("publish", "push the built images and the chart to this registry, instead of building", func(registry string) error {
		action = func() error { return r.publish(registry) }
		return nil
	})
	flag.Parse()
	r.archs = strings.Split(*archs, ",")
	if err := action(); err != nil {
		log.Fatal("error: ", err)
	}
}
