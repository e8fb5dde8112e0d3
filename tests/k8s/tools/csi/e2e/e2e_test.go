// Package e2e runs Kubernetes' external storage specs. Unlike upstream's e2e.test it links no other
// suite, so it needs few packages beyond those already compiled for the sidecars.
package e2e

import (
	"flag"
	"os"
	"testing"

	"github.com/onsi/ginkgo/v2"
	"github.com/onsi/gomega"
	"k8s.io/kubernetes/test/e2e/framework"
	"k8s.io/kubernetes/test/e2e/framework/config"

	// Prints a failed spec's events and pods.
	_ "k8s.io/kubernetes/test/e2e/framework/debug/init"
	// Defines the specs when -storage.testdriver is parsed.
	_ "k8s.io/kubernetes/test/e2e/storage/external"
)

func TestMain(m *testing.M) {
	flags := flag.CommandLine
	framework.RegisterCommonFlags(flags)
	framework.RegisterClusterFlags(flags)
	config.CopyFlags(config.Flags, flags)
	flag.Parse()
	framework.AfterReadingAllFlags(&framework.TestContext)
	os.Exit(m.Run())
}

func TestExternalStorage(t *testing.T) {
	gomega.RegisterFailHandler(framework.Fail)
	suite, reporter := framework.CreateGinkgoConfig()
	ginkgo.RunSpecs(t, "Ballast CSI driver", suite, reporter)
}
