Feature: Faults that wait
  The site works now. P12: it also would after any restart. P3: a lost replica would be replaced. P5: the data would
  be there again. P14: no confirmed write would be lost. No promise demands the other scenarios: they are reported on
  their own.

  Rule: Every part would come back, with all its data

    @acceptance @nodes @P12
    Scenario: Every service would start again
      Given all declared machines
      Then each of their services accepts what it would be started with now

    @acceptance @nodes @P12
    Scenario: Every machine would find its data after a reboot
      Given all declared machines
      Then each of them would mount its file systems, and has its data on a disk

    @acceptance @site @P3
    Scenario: A new replica would be like the others
      Then Kubernetes would accept a new replica, and leave it unchanged

    @acceptance @database @P5 @P14
    Scenario: The site's tables are written to disk
      Then the data nodes write every table of the site to disk

    @acceptance @database @P5 @P12
    Scenario: The database runs with the settings of its next start
      Then no setting of an SQL node differs from its configuration file, now or at its next start

  Rule: No firewall rule or edit of one machine waits for the next failure

    @acceptance @nodes
    Scenario: Every part could connect again
      Given all declared machines
      Then each of them can open the connections that it needs after a restart

    @acceptance @nodes
    Scenario: Peers run with the same settings
      Then each machine runs with the same settings as the others of its role

  Rule: Only the environment and the site itself change the site

    @acceptance @site
    Scenario: Nothing undeclared changes the site's replicas
      Then no manual setting, autoscaler or stray Pod acts on the site

    @acceptance @database
    Scenario: Nothing undeclared changes the site's data
      Then no trigger or event of another account acts on the site's schema

  Rule: What will expire or run out soon gets a warning with a date

    @acceptance @hypervisor
    Scenario: Nothing has run out
      When disks, memory for data, certificates and keys are measured
      And the support of the installed versions is looked up
      Then none of them is used up
