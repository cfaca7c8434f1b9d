@recovery @drill @P12
Feature: Coming back
  P12: what is configured survives a reboot. Machines that are rebooted or lose their power come back as they were,
  without help, within the time that follows from the cluster's own timers.

  Background:
    Given visitors and editors at work
    And the machines of the Kubernetes nodes

  Rule: A reboot loses nothing that was configured

    @build_check
    Scenario: A worker is rebooted
      When a worker is rebooted
      Then visitors are served again within the time that the target's timers allow
      And the target is whole again by itself
      And the kubelet of each of them was started once
      And each of them still has all that was configured

  Rule: A power cut loses nothing that was configured

    @power_cut @core
    Scenario: All machines lose their power at once
      When everything loses its power at once
      Then visitors are served again within the time that the target's timers allow
      And the target is whole again by itself
      And each of them still has all that was configured
